"""Reports: turns the measurements of several rounds into medians, tables and plots."""
