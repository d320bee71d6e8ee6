"""The client's routing, retries and sessions."""
