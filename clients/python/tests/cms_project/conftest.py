pytest_plugins = ["reeve.pytest"]
