"""What the nodes report about each other and about their disks, and which node that implicates. Pure."""
