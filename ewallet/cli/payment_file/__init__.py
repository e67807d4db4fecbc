"""Payment files: read CSV or Parquet, and validate every transfer before any is sent."""
