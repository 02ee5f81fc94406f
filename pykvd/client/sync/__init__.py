"""The blocking client: every call blocks until it is answered or times out."""
