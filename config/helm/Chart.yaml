apiVersion: v2
name: pgherd
description: PostgreSQL with automatic failover
version: 1.2.0
