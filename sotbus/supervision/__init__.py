"""Work that has ended or is stuck: jobs, expected answers, held mail, stalls, and the notices about them."""
