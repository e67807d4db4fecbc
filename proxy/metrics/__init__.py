"""The `/metrics` endpoint, in Prometheus's text format.

At a scrape, the proxy gathers the status reports of all writers, readers and proxies, and derives
the metrics from them. One scrape therefore covers all of those processes.

    families    the table of metrics, from which their reference page is generated too
    exporter    gathers the reports
    samples     derives each metric's samples from the reports; no I/O
    exposition  renders the samples as text
"""
