"""Change the text of a JSON, TOML or YAML file only where its data changes.

The libraries that parse these formats cannot write a file back unchanged. Even tomlkit deletes the comments below a
table with that table. Here they parse and render values, and each format's module finds the place for an edit.
Removing what was just added restores the original text.
"""
