"""Infrastructure that the services share: the broker, local storage and the process runtime."""
