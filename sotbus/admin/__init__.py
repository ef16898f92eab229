"""The setting up, linking and checking of boxes."""
