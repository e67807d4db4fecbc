# Accepts the tokens of an identity provider. See docs/operate/access.md.
#
#   docker compose -f docker-compose.yml -f deploy/tokens.yml up --wait
#
# The proxies get a route to the outside, which they need to fetch the provider's public keys.

x-proxy: &proxy
  networks: [core, edge, egress]
  environment:
    EWALLET_JWT_ISSUER: ${EWALLET_JWT_ISSUER:?}
    EWALLET_JWT_AUDIENCE: ${EWALLET_JWT_AUDIENCE:?}
    EWALLET_JWT_KEYS: ${EWALLET_JWT_KEYS:?}
    EWALLET_JWT_AUDIENCE_CLAIM: ${EWALLET_JWT_AUDIENCE_CLAIM:-}
    EWALLET_JWT_SCOPE_CLAIMS: ${EWALLET_JWT_SCOPE_CLAIMS:-}
    EWALLET_JWT_SCOPE_PREFIX: ${EWALLET_JWT_SCOPE_PREFIX:-}
    EWALLET_JWT_BACKENDS: ${EWALLET_JWT_BACKENDS:-}
    https_proxy: ${https_proxy:-${HTTPS_PROXY:-}}
    no_proxy: ${no_proxy:-${NO_PROXY:-}}

services:
  proxy-1: *proxy
  proxy-2: *proxy

networks:
  egress: {}
