"""The operator's subcommands, which need access to the NATS servers or the data folder.

These run a wallet:

    up              `ewallet up`
    roles           `ewallet proxy`, `writer` and `reader`
    cluster_config  `ewallet cluster-config`
    watchdog        `ewallet watchdog`
    keys            `ewallet keys`
    upgrade         `ewallet upgrade`

These write or restore a backup:

    backup          `ewallet backup`
    backup_status   `ewallet backup status`
    backup_base     `ewallet backup base`
    restore/        `ewallet restore`
    finish_restore  `ewallet keep-restore` and `finish-restore`
    split           `ewallet split`

These read a wallet's history:

    audit           `ewallet verify`, `checkpoint` and `replay`
    report          renders the report of `ewallet verify`
    export          `ewallet export`
    sql             `ewallet sql`
    trial_balance   `ewallet trial-balance`

The subcommands share these modules:

    connection      the options for connecting to NATS
    history         the options that choose between a running wallet and a backup
"""
