"""Converts between protobuf and the model's values, and between errors and statuses. The generated code is in gen/."""
