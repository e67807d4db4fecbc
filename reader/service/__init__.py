"""The reader's I/O shell: consumes journals, pushes results and changes, and flushes rows."""
