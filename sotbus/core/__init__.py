"""The bus on trio: the send pipeline (:mod:`sotbus.core.send`) and the wake loop (:mod:`sotbus.core.wake`)."""
