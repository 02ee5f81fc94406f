"""The console: browser pages that show the data, its history and the cluster.

The folder `static/` has the program that runs in the browser. The module `files` serves it, and
`address` says at which URL. The pages read and write through the JSON gateway, with the permissions
of the user who is logged in. Only the page Queues has requests of its own, in `api.http.queues`.
"""
