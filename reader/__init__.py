"""The read side: consumes the journals, serves queries and pushes results to the proxies."""
