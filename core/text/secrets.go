package text

// The sentences about secrets. No argument is the value of a secret or of a variable.
var (
	SecretCreated  = define("SecretCreated", "the secret %[1]s was created", "")
	SecretDeleted  = define("SecretDeleted", "the secret %[1]s was deleted", "")
	SecretReplaced = define("SecretReplaced", "the secret %[1]s has a new value", "")

	SecretEmpty  = define("SecretEmpty", "the value of the secret is empty", "use a file or an input with at least one byte")
	SecretExists = define("SecretExists", "the secret %[1]s already exists", "add --replace to give it this value, or use another name")
	SecretInUse  = define("SecretInUse",
		"the secret %[1]s is used by %[2]s",
		"delete these VMs, or change them as in 'blixard vm update %[3]s --secret none --now'")
	SecretNotFound     = define("SecretNotFound", "there is no secret named %[1]q", "'blixard secret list' shows the secrets")
	SecretTooLarge     = define("SecretTooLarge", "the value of the secret is larger than %[1]s KiB", "keep larger files in a volume")
	SpecSecretNotFound = define("SpecSecretNotFound", "there is no secret named %[1]q", "create it with 'blixard secret create %[1]s FILE'")

	SecretHidesMount = define("SecretHidesMount",
		"the VM mounts something at %[1]s, and /run/secrets is a file system in memory",
		"mount it at another path, or make it a secret")
	SecretHasProjectFiles = define("SecretHasProjectFiles",
		"the name %[1]q is reserved for the files of a project, which no VM may get",
		"use another secret; 'blixard backup files PROJECT --deployed' prints those files")
	SecretModeInvalid = define("SecretModeInvalid", "%[1]q is not the mode of a file", "use octal digits from 0001 to 0777, such as 0400")
	SecretPathInvalid = define("SecretPathInvalid",
		"%[1]q is not the path of a file",
		"use a name such as password, or an absolute path, without . or .. and with at most 255 characters")
	SecretPathNeedsProgram = define("SecretPathNeedsProgram",
		"only a VM with a container image can have a secret outside of /run/secrets",
		"use a name such as password")
	SecretPathTaken       = define("SecretPathTaken", "two secrets need the path %[1]s", "give one of them another target")
	SecretVariableHasFile = define("SecretVariableHasFile", "a variable has no path, owner or mode", "remove them, or list the secret twice")
	SecretVariableIsSet   = define("SecretVariableIsSet", "the variable %[1]s gets both a value and a secret", "remove one of them")

	SecretVariableNeedsProgram = define("SecretVariableNeedsProgram",
		"only a VM with a container image can get a secret as a variable",
		"let the guest read the file in /run/secrets")
	SecretsNeedAgent = define("SecretsNeedAgent",
		"a process has no guest agent, so it can't get secrets",
		"use a container image, or let the program read a file of its host")
	ValueHidden = define("ValueHidden",
		"%[1]s has the value (hidden), which Blixard shows in place of a value that a role may not read",
		"write the real value, or read the resource again with a role that may change it")
)
