#!/bin/sh
# TaskProlog in slurm.conf, for sites with burst buffers: carries out the job's "#RFS broadcast" directives before its script begins. It runs
# as the job's user, and what it prints as "print" is in the job's output. A broadcast that fails costs only speed, so the job starts anyway.
[ -n "$RFS_BROADCAST_1" ] && [ -z "$SLURM_STEP_ID" ] || exit 0 # the batch script has no number of a step
PATH=/usr/local/bin:/usr/bin:/bin # the environment is the user's
[ ! -r /etc/rfs/slurm.conf ] || . /etc/rfs/slurm.conf
export PATH
i=1
while path=$(printenv "RFS_BROADCAST_$i"); do
	rfs job broadcast --quiet -- "$SLURM_JOB_ID" "$path" </dev/null 2>&1 | sed 's/^/print /'
	i=$((i + 1))
done
