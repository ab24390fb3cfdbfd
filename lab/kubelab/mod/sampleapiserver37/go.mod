module sampleapiserver37

go 1.26.0

require k8s.io/sample-apiserver v0.37.2
