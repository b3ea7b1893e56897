version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
  except:
    # Get and every change return the resource itself, so that a program has one type for
    # it and can pass it on.
    - RPC_RESPONSE_STANDARD_NAME
    - RPC_REQUEST_RESPONSE_UNIQUE
breaking:
  use:
    - FILE
