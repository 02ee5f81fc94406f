"""Values as text, written and read as the Go standard library does it.

Operators bring etcd's flags and unit files along, and scripts match texts of etcdctl such as
`strconv.ParseInt: parsing "x": invalid syntax`.
"""
