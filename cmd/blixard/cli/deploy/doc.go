// Package deploy has 'blixard deploy' and 'blixard vm modules'. The deletion and the rollback of a project take the same steps.
//
// A deploy reads a compose file, spec files or a flake, prints the plan, asks, and shows the progress.
// Package rpc/deploy/rollout makes its decisions, and rpc/deploy sends its requests. The steps are:
//
//	openSource   find and read the files, without a cluster
//	readFlake    evaluate a flake, on a host or on this machine
//	resolve      complete the project with what depends on the cluster
//	propose      make the plan, print it, and ask
//	provide      upload, build and pull what the plan needs; then propose again
//	execute      carry out the plan
//
// From resolve on, a deploy holds the lock of its project, unless it is a dry run.
package deploy
