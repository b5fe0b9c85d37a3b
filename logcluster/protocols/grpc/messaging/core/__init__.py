"""The decisions of `MessagingService`."""
