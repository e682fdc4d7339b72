package health

import (
	"fmt"
	"time"

	"rfs/raftmeta/attr"
)

// endingJobs reports the job spaces whose files will be removed within a day.
func endingJobs(p *Picture) (out []Problem) {
	for i := range p.Replicas {
		for j := range p.Replicas[i].EndingJobs {
			out = append(out, p.endingJob(&p.Replicas[i].EndingJobs[j]))
		}
	}
	return out
}

func (p *Picture) endingJob(j *attr.JobSpace) Problem {
	when := "soon"
	if j.Expires != nil {
		when = "at " + j.Expires.Local().Format(time.DateTime)
		if !j.Expires.After(p.Now) && j.Mounts > 0 {
			when = "when the last client unmounts it"
		}
	}
	return Problem{Severity: Info, Name: "job_ends", Subject: j.Name,
		Text:   fmt.Sprintf("the space of job %s ends %s, and its files are removed", j.Name, when),
		Remedy: "copy what is needed, or extend the time", Command: "rfs job extend " + Quote(j.Name) + " --ttl 1d"}
}
