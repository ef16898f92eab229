"""Wire formats: the message line, strict JSON, frames, and a node's requests and responses."""
