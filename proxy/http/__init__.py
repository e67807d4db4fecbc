"""The HTTP layer: connections, routing, endpoints and the API documentation.

A request passes through these modules:

    port               listens, with or without TLS
    tls                TLS for one connection, in bounded memory
    tls_filters        rejects the TLS handshake messages that would cost too much
    server             the HTTP server, its limits and its graceful shutdown
    connection         one client's connection
    routing            finds the endpoint, authorises the request, and validates its parameters
    app                the application state and the request object that a handler receives
    endpoints/         the handlers
    bodies             reads a body, within limits of size and time
    submission         submits a command to the gateway, and turns its outcome into a response
    whole_response     sends a response in one write
    request_log        request ids, and the log of failed requests

These handle requests with many items:

    batches            batches of transfers
    account_batches    batches of new accounts
    coalesced          independent payments that share one request

These keep one client from exhausting the process:

    pacing             bounds the parsing that a connection gets at a time
    backlog            bounds the bytes that all connections keep in memory
    batch_memory       bounds the memory of batches

The rest are:

    certificate        the TLS certificate, which is reloaded when its files change
    cors               cross-origin resource sharing
    opening_conflicts  explains how a rejected opening differs from the account's first opening
    openapi            generates the OpenAPI document
    errors_page        generates the page `/docs/errors`
    files              serves the console and the documentation
"""
