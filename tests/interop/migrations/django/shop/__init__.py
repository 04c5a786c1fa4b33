"""A Django app with two migrations."""
