"""`Client.schedule`, which runs a function once in each period, on one of many processes.

`periods` divides time into periods, and `records` has the keys in which the processes share what
has run. `scheduling` decides when to call the function, and `pace` sleeps between the calls.
`status` describes schedules for operators.
"""
