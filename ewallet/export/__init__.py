"""A wallet's history as tables: Parquet files for `ewallet export`, and DuckDB for `ewallet sql`.

    frames ──▶ `tables` ──▶ rows and Arrow batches ──▶ `parquet` ──▶ files ──▶ `database`

pyarrow and DuckDB are optional, so only those two commands import this package.
"""
