// Package specfile reads and writes spec files, which describe VMs in YAML or JSON.
//
// Each document of a file is one VM, with name, labels, and the fields of the API's VMSpec under
// the API's names. Four rules adapt them to people:
//
//	API                                       file
//	memory_bytes: 536870912                   memory: 512MiB
//	stop_grace: "90s"                         stop_grace: 1m30s
//	restart_policy: RESTART_POLICY_NEVER      restart_policy: never
//	{host_port: 8080, guest_port: 80}         8080:80 (see shortForms)
//
// The reader, the writer and the JSON schema apply these rules to the descriptors of the API. So a
// new field of VMSpec needs no code here.
//
// The files of a [Project] also have other kinds of documents, and VMs with more fields, such as replicas: see [ReadProject].
//
// A mistake in a file must not change a VM. So the reader rejects all that it would otherwise have
// to ignore, except top-level fields that begin with x-. The reader checks only the form of a spec,
// and the cluster checks the meaning. The package opens no files: see [Reference].
package specfile
