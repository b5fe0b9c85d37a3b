module exchange

go 1.26.0
