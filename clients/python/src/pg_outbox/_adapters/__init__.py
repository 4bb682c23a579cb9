"""One module for each client. Each is imported only if the application uses that client."""
