"""Address resolution: finding the one recipient that an address means, or the reason why there is none."""
