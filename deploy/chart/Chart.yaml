apiVersion: v2
name: folkmoot
description: An etcd-compatible store for service discovery, configuration, locks and leader election
home: https://github.com/folkmoot/folkmoot
version: "0.1.0"
appVersion: "0.1.0"
kubeVersion: ">=1.27.0-0"
