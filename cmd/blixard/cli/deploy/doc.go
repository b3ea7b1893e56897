// Package deploy has 'blixard deploy', the other commands that change a whole project, and 'blixard vm modules'.
//
// A deploy reads a compose file, spec files or a flake, prints the plan, asks, and shows the progress.
// Package rpc/deploy/rollout makes its decisions, and rpc/deploy sends its requests. The steps are:
//
//	open      find and read the files, connect, and evaluate a flake on a host or on this machine
//	resolve   complete the project with what depends on the cluster
//	plan      make the plan, print it, and ask; upload, build and pull what it needs; then plan again
//	apply     carry out the plan, store the project's files, and print the result
//
// Each mode has its own entry, which calls the steps that it needs:
//
//	deployment.deploy   a deploy, also for 'compose up', the ingress and the web console
//	deployment.dryRun   prints one plan; a deletion and a rollback have their own
//	Cmd.PrepareOneOff   creates or starts what a single command needs
//	DeleteCmd.Run       deletes a project; Down does so by the rules of Compose
//	rollback.run        undoes the last deploy
//
// Each entry except a dry run holds the lock of the project from before its plan until its end.
package deploy
