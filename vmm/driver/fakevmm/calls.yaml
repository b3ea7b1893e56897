# All that we say to cloud-hypervisor and Firecracker: each request with every
# field that may be in its body, and Firecracker's configuration file. The fake
# takes nothing else; a test holds this against the vendors' own descriptions.
firecracker:
  GET /:
    answer: InstanceInfo
  PATCH /vm:
    schema: Vm
    body: {type: object, fields: {state: {type: string, enum: [Paused, Resumed], required: true}}}
  PUT /actions:
    schema: InstanceActionInfo
    body: {type: object, fields: {action_type: {type: string, enum: [SendCtrlAltDel], required: true}}}
  PUT /snapshot/create:
    schema: SnapshotCreateParams
    body:
      type: object
      fields:
        snapshot_path: {type: string, required: true}
        mem_file_path: {type: string, required: true}
        snapshot_type: {type: string, enum: [Full]}
  PUT /snapshot/load:
    schema: SnapshotLoadParams
    body:
      type: object
      fields:
        snapshot_path: {type: string, required: true}
        mem_backend:
          type: object
          required: true
          fields:
            backend_type: {type: string, enum: [File], required: true}
            backend_path: {type: string, required: true}
        clock_realtime: {type: boolean}
        vsock_override: {type: object, fields: {uds_path: {type: string, required: true}}}
        resume_vm: {type: boolean}
        network_overrides:
          type: array
          items:
            type: object
            fields:
              iface_id: {type: string, required: true}
              host_dev_name: {type: string, required: true}
  PATCH /balloon:
    schema: BalloonUpdate
    body: {type: object, fields: {amount_mib: {type: integer, required: true}}}
  GET /balloon/statistics:
    answer: BalloonStats
  config-file:
    schema: FullVmConfiguration
    body:
      type: object
      fields:
        boot-source:
          type: object
          required: true
          fields:
            kernel_image_path: {type: string, required: true}
            initrd_path: {type: string}
            boot_args: {type: string}
        machine-config:
          type: object
          fields:
            vcpu_count: {type: integer, required: true}
            mem_size_mib: {type: integer, required: true}
            smt: {type: boolean}
        drives:
          type: array
          required: true
          items:
            type: object
            fields:
              drive_id: {type: string, required: true}
              path_on_host: {type: string}
              is_root_device: {type: boolean, required: true}
              is_read_only: {type: boolean}
              io_engine: {type: string, enum: [Async]}
              cache_type: {type: string, enum: [Writeback], required: true}
              rate_limiter:
                type: object
                fields:
                  bandwidth: {type: object, fields: {size: {type: integer, required: true}, refill_time: {type: integer, required: true}}}
                  ops: {type: object, fields: {size: {type: integer, required: true}, refill_time: {type: integer, required: true}}}
        network-interfaces:
          type: array
          items:
            type: object
            fields:
              iface_id: {type: string, required: true}
              host_dev_name: {type: string, required: true}
              guest_mac: {type: string}
        vsock: {type: object, fields: {guest_cid: {type: integer, required: true}, uds_path: {type: string, required: true}}}
        balloon:
          type: object
          fields:
            amount_mib: {type: integer, required: true}
            deflate_on_oom: {type: boolean, required: true}
            stats_polling_interval_s: {type: integer}
            free_page_reporting: {type: boolean}
cloud-hypervisor:
  GET /api/v1/vm.info:
    answer: VmInfo
  GET /api/v1/vm.counters:
    answer: VmCounters
  PUT /api/v1/vm.snapshot:
    schema: VmSnapshotConfig
    body: {type: object, fields: {destination_url: {type: string, required: true}}}
  PUT /api/v1/vm.restore:
    schema: RestoreConfig
    body: {type: object, fields: {source_url: {type: string, required: true}}}
  GET /api/v1/vmm.ping:
    answer: VmmPingResponse
  PUT /api/v1/vm.send-migration:
    schema: SendMigrationData
    body: {type: object, fields: {destination_url: {type: string, required: true}}}
  PUT /api/v1/vm.receive-migration:
    schema: ReceiveMigrationData
    body: {type: object, fields: {receiver_url: {type: string, required: true}}}
  PUT /api/v1/vm.pause: {}
  PUT /api/v1/vm.resume: {}
  PUT /api/v1/vm.power-button: {}
  PUT /api/v1/vm.resize:
    schema: VmResize
    body: {type: object, fields: {desired_balloon: {type: integer, required: true}}}
  PUT /api/v1/vmm.shutdown: {}
