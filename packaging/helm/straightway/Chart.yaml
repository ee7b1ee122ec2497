apiVersion: v2
name: straightway
description: A mirror and HTTP cache for models, container images and packages
type: application
version: 0.1.1
appVersion: "0.1.1"
home: https://github.com/straightway-cache/straightway
keywords: [cache, mirror, huggingface, registry]
