module folkmoot/testing/harness

go 1.26.0
