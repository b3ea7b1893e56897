version: v2
inputs:
  - directory: ../../..
    paths: [../../../proto/blixard/v1]
plugins:
  - local: protoc-gen-py
    out: .
    opt: init_files=false # blixard/__init__.py is written by hand
    strategy: all
  - local: protoc-gen-connectrpc
    out: .
    strategy: all
