"""The console: browser pages that show the data, its history and the cluster.

`static/` is the program in the browser, which `files` serves at `address`. The pages read and write
through the JSON gateway, with the permissions of the user who is logged in. Only the page Queues
has requests of its own, in `api.http.queues`.
"""
