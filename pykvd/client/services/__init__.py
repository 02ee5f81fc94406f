"""The calls of each service, as plans for the engine. Read `calls` first."""
