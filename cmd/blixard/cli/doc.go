// Package cli is the command line of Blixard: the root of the grammar, help and completion.
//
// A command is a struct whose fields are its flags, as kong reads them. Packages below this one, such as vm,
// storage, cluster and deploy, declare the commands, and are ordinary clients of the public API. A command's Run
// method takes any of these arguments:
//
//	*cmdclient.Client  the connection to the cluster, which is opened before Run
//	cmdclient.Opener   opens that connection later, after the command has checked its input
//	*output.Terminal   the standard files, -o and -y
//	*cmdclient.Flags   the flags of every command
//	context.Context    ends when the user interrupts the command
//
// The commands of package host need Linux. Only host_linux.go imports that package, and on other systems
// host_other.go replaces each of its commands with an explanation.
//
// The optional methods LocalNode, RunsProgram and WritesDirectory change how Run treats a command. An
// error of a command becomes a message and an exit code; see package failure.
package cli
