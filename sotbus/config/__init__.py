"""Reading and editing of the config file, the peers file, the key file and other programs' settings files."""
