module writer

go 1.22
