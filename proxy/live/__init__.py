"""Live balances: streams the changes of accounts from the readers to subscribed clients.

When Ann's app subscribes to her account, the proxy announces that account to the readers of her
partition. They then push each change, and the proxy forwards it over her WebSocket. A push can be
lost, so the proxy detects gaps, and fills them with a query.

    websocket   one client's WebSocket
    requests    the messages from the client
    messages    the messages to the client
    watches     announces the watched accounts, and receives their changes
    feed        gives each listener every change once and in order; no I/O
    send_queue  a client's outgoing queue, which skips to the latest state if the client is slow
    limits      the limits of subscriptions
"""
