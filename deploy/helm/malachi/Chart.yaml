apiVersion: v2
name: malachi
description: A durable, replicated log broker
version: 0.7.0
appVersion: 0.7.0
# Earlier versions do not recreate the volume claim of a pending pod, which replacing a volume relies on.
kubeVersion: ">=1.27.0-0"
