module exchange

go 1.27.0
