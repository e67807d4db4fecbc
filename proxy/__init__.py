"""The wallet's HTTP server. It holds each transfer request open until the result arrives."""
