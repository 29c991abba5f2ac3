"""What the scripts bench-*.py share, and the parts of `make bench`."""
