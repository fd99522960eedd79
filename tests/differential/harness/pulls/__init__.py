"""Generated pulls, judged by Docker: see tests/scripts/pulls."""
