module sqsload

go 1.27.0
