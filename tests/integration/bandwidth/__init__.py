"""A member's bulk work on a disk with little bandwidth."""
