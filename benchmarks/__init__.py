"""Speed, as ratios in one run (``make bench``). Each module prints its figures beside their limits."""
