"""Pure decisions about the ACLs, quotas and credentials of callers."""
