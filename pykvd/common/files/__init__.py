"""Files and directories that survive a power cut or a rename. Read `durable` first."""
