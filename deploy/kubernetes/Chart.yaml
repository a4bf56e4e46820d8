apiVersion: v2
name: quorate
description: A failover cluster for MySQL and MariaDB replication
type: application
version: 0.6.0
appVersion: "0.6.0"
# The proxy's `sleep` hook needs 1.30.
kubeVersion: ">=1.30.0-0"
