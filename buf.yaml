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
  ignore:
    # Servers, and clients of the same version, use these among themselves.
    - proto/blixard/host/v1
    - proto/blixard/log/v1
    - proto/blixard/web/v1
