package text

// Refusals and events about users, tokens and keys.
var (
	AccessReviewed   = define("AccessReviewed", "the users, tokens and nodes of the backup were reviewed, and work again", "")
	AccessUnreviewed = define("AccessUnreviewed",
		"the cluster was restored from a backup, and accepts no user, token or node until their list is reviewed",
		"let the user who restored it, or root, run 'blixard --context local cluster review-access' on the restored server")
	NothingToReview   = define("NothingToReview", "no user, token or node waits for a review", "'blixard cluster status' shows the state of the cluster")
	AuthorityReplaced = define("AuthorityReplaced", "the cluster has a new CA, and all tokens are revoked", "")
	CallerUnknown     = define("CallerUnknown",
		"the request has no key or token of a user or node of this cluster",
		"ask an admin for an invitation, and run 'blixard login TOKEN'")
	HostDeniesProcess = define("HostDeniesProcess",
		"does not allow process VMs (serve --allow process, or 'BLIXARD_ALLOW=process blixard node restart')", "")
	KeysChanged   = define("KeysChanged", "a server was evicted, or the keys of the cluster were replaced, during this request", "repeat the command")
	InvitedAsHost = define("InvitedAsHost",
		"the invitation is for a host, and this node does not run VMs",
		"create another invitation with 'blixard node invite --role server'")
	InvitedNameIsMember = define("InvitedNameIsMember",
		"the node %[1]s is a member already",
		"leave that name out; if its machine is gone or was reinstalled, first run 'blixard node remove --lost %[1]s'")
	JoinedUnderOtherName = define("JoinedUnderOtherName",
		"the cluster has admitted the key of this machine as the node %[1]s",
		"give this node that name again, or if this machine is a clone, delete the file \"joining\" in its data directory; "+
			"then run 'blixard node restart'")
	NameNotInvited = define("NameNotInvited",
		"the invitation is not for %[1]s, or %[1]s has joined with it already; it can still admit %[2]s",
		"correct the name of this machine, or let an admin run 'blixard node invite %[1]s'")
	NamesOnlyForNodes = define("NamesOnlyForNodes", "only an invitation for nodes can have their names", "leave the names out")
	KeyInUse          = define("KeyInUse", "another user or node has the same key", "use a new key")
	NodeAddressInUse  = define("NodeAddressInUse",
		"the node %[1]s has the address %[2]s",
		"use another address, or remove that node first: 'blixard node remove --lost %[1]s'")
	NodesOnly   = define("NodesOnly", "only a %[2]s of the cluster may do this, and %[1]s is not one", "")
	RoleInvalid = define("RoleInvalid", "the role is missing or unknown", "use viewer, operator, editor or admin")
	RoleTooLow  = define("RoleTooLow",
		"%[1]s has the role %[2]s, and the right '%[3]s' requires the role %[4]s",
		"ask an admin for this role; 'blixard user can-i --help' lists the rights")
	StateFull = define("StateFull",
		"the records of the cluster use %[1]s MiB, and the limit for the role %[2]s is %[3]s MiB",
		"delete VMs, snapshots or other resources with large specs or annotations")
	TokenExpired = define("TokenExpired",
		"the token has expired: it was valid until %[1]s UTC, and the clock of a server shows %[2]s UTC",
		"ask an admin for a new token; if one of these times is wrong, first correct the clocks of the servers")
	TokenForAPI   = define("TokenForAPI", "token %[1]s: the API token %[2]s, with the role %[3]s", "")
	TokenForNode  = define("TokenForNode", "token %[1]s: an invitation for a node, with the role %[2]s", "")
	TokenForNodes = define("TokenForNodes", "token %[1]s: an invitation for the nodes %[2]s, with the role %[3]s", "")
	TokenForUser  = define("TokenForUser", "token %[1]s: an invitation for the user %[2]s, with the role %[3]s", "")
	TokenInvalid  = define("TokenInvalid",
		"the token is not valid here: it has expired, was revoked or used, or has another purpose",
		"ask an admin for a new token")
	TokenKindInvalid = define("TokenKindInvalid", "the kind of the token is missing or unknown", "create a token for a node, a user or the API")
	TokenLifetime    = define("TokenLifetime", "the lifetime is not between one second and ten years", "use a time such as 24h")
	TokenNameInUse   = define("TokenNameInUse", "an API token named %[1]s exists", "use another name, or revoke that token")
	TokenNotFound    = define("TokenNotFound", "no token has the id %[1]s", "'blixard token list' shows the existing ones")
	TooManyTokens    = define("TooManyTokens", "the cluster has %[1]s tokens, which is the limit", "revoke some of those in 'blixard token list'")
	TooManyUsers     = define("TooManyUsers", "the cluster has %[1]s users, which is the limit", "remove some of those in 'blixard user list'")
	UserHasRole      = define("UserHasRole", "%[1]s has the role %[2]s", "")
	UserKeepsRole    = define("UserKeepsRole",
		"%[1]s can't be removed, because it would then have the role that its node gives to local users",
		"to take all of its rights, run 'blixard user update %[1]s --role none'")
	UserNotFound = define("UserNotFound",
		"no user is named %[1]s",
		"'blixard user list' shows the existing ones; local users are named local/NODE or local/NODE/UID")
	UserRemoved = define("UserRemoved", "%[1]s is removed", "")
)

// Refusals about projects, and about values that only admins may set.
var (
	LeaseNeedsAdmin = define("LeaseNeedsAdmin",
		"only admins may give a VM a lease of %[1]s, because it delays the failover of all VMs of its host",
		"use --lease %[2]s or less, or ask an admin")
	FileNameNeedsAdmin = define("FileNameNeedsAdmin",
		"only admins may name a file %[1]s, because their VMs could boot it by that name",
		"begin the name with %[2]s, as in 'blixard image upload FILE %[2]s%[1]s'")
	GuardedNeedsAdmin = define("GuardedNeedsAdmin",
		"this concerns a guarded VM, which has access to its host, a privileged port, a domain, a DNS name with a dot or a bridge: "+
			"%[1]s has the role %[2]s, and the right 'reach-host' requires the role admin",
		"ask an admin to do it")
	NetworkNeedsAdmin = define("NetworkNeedsAdmin",
		"only admins may attach a VM to the network %[1]s, because it is a bridge or reaches ports of the hosts",
		"use another network, or ask an admin")
	ProjectIsClosed = define("ProjectIsClosed",
		"the %[1]s %[2]s is reserved for the project %[3]s: %[4]s has the role %[5]s, and the right 'deploy' requires the role admin",
		"use another %[1]s, or ask an admin")
	ProjectIsFixed = define("ProjectIsFixed",
		"%[1]s belongs to the project %[2]s, and can't join the project %[3]s",
		"use another name, or delete it first")
)

// The events of a user who enters a VM.
var (
	AuditAttach     = define("AuditAttach", "%[1]s attaches to the program of %[2]s", "")
	AuditConsole    = define("AuditConsole", "%[1]s types at the console of %[2]s", "")
	AuditCopyFrom   = define("AuditCopyFrom", "%[1]s copies files from %[2]s", "")
	AuditCopyTo     = define("AuditCopyTo", "%[1]s copies files to %[2]s", "")
	AuditExec       = define("AuditExec", "%[1]s runs a command in %[2]s", "")
	AuditProcesses  = define("AuditProcesses", "%[1]s lists the processes of %[2]s", "")
	AuditSignal     = define("AuditSignal", "%[1]s sends a signal to the program of %[2]s", "")
	AuditWasEarlier = define("AuditWasEarlier", "this began %[1]s s before it could be recorded", "")
)

// The events of secrets and data that leave the cluster.
var (
	ExportDisk    = define("ExportDisk", "%[1]s downloads the volume %[2]s", "")
	ExportFiles   = define("ExportFiles", "%[1]s reads the files of the project %[2]s", "")
	ExportImage   = define("ExportImage", "%[1]s downloads the image %[2]s", "")
	ExportOther   = define("ExportOther", "%[1]s gets the answer to %[2]s", "")
	ExportSheet   = define("ExportSheet", "%[1]s reads the recovery sheet, which opens all backups", "")
	ExportState   = define("ExportState", "%[1]s downloads the cluster's state, which contains the key of the CA", "")
	SecretGranted = define("SecretGranted", "the VM gets the secret %[1]s", "")
)
