"""Doctor's probes: tests that write files, on this box alone or together with another box."""
