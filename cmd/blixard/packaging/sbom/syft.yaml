# The settings with which scripts/package runs Syft. The result must not depend on the machine or on the network.
check-for-app-update: false
default-catalogers: [go-module-binary-cataloger, javascript-lock-cataloger]
select-catalogers: [-file] # files would be listed with their temporary paths
file:
  metadata:
    selection: none
golang:
  search-local-mod-cache-licenses: true # the build has downloaded each module
  main-module-version:
    from-contents: false
javascript:
  include-dev-dependencies: false
