"""The ``nats`` plugin: links between nodes through a NATS cluster, which knows each node by its certificate."""
