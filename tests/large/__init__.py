"""Work that is slow but advances, on the slow profile of the harness."""
