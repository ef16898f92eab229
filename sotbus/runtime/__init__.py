"""Support for trio programs: worker threads limited per mounted file system, timers, and watching for new mail."""
