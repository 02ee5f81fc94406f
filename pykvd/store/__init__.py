"""The replicated state, how commands change it, and its files."""
