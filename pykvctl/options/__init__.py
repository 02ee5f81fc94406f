"""The command line, on click and `pykvd.common.flags`.

`command` declares commands and their flags, `global_flags` the flags that every command has;
`usage` and `completing` write help and completions as etcdctl does.
"""
