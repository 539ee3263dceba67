module writer

go 1.27.0
