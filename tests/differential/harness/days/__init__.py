"""Random days of a Compose project. See tests/scripts/days; __main__.py is the entry."""
