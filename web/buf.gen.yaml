version: v2
clean: true
inputs:
  - directory: ..
    paths: [../proto/blixard/v1, ../proto/blixard/web]
plugins:
  - local: protoc-gen-es
    out: gen
    opt: target=ts
    strategy: all
