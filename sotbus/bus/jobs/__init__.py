"""The caller's side of jobs: starting, submitting and cancelling them. The node only tracks them."""
