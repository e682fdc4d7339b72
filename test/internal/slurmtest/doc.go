// Package slurmtest tests the hooks in slurm/ without Slurm and without a cluster. It calls them with the arguments that Slurm's
// versions give, and looks at the commands that they start. slurm/test.sh runs them in a real Slurm.
package slurmtest
