"""Decides about a cluster's members without an administrator. Pure: no clock, no network."""
