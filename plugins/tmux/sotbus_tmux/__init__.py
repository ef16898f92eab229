"""The ``tmux`` plugin: it wakes a session by typing one fixed line into its pane, if the prompt there is empty."""
