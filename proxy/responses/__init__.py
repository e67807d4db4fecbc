"""The documents of answers: results, problems and status. Pure."""
