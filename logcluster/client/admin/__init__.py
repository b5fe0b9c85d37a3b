"""The admin client, `client.admin`: one module of calls for each subject, and the types that they return."""
