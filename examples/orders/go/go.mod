module orders

go 1.26.0

require logcluster.example/clients/go v0.14.0
