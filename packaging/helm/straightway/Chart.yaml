apiVersion: v2
name: straightway
description: A mirror and HTTP cache for models, container images and packages
type: application
version: 0.2.0
appVersion: "0.2.0"
home: https://github.com/straightway-cache/straightway
keywords: [cache, mirror, huggingface, registry]
