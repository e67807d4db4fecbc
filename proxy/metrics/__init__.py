"""`/metrics`: the table of metric families, and the exporter that gathers and renders them."""
