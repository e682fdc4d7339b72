package ondemand

// An order goes from the keeper to all members. Orders and replies are lines of JSON, which package agent carries:
//
//	keeper                      node
//	prepare: name, key ---->         makes DIR/rfs-ondemand-NAME
//	                       <---- address
//	serve: replicas    ---->         starts the daemon
//	mount              ---->         mounts the job's space
//	end of the stream  ---->         unmounts, removes the directory, and exits
//	                       <---- end
//	clear: directory   ---->         removes the data that killed members have left there
//
// A node also ends at SIGTERM, or when its keeper dies.
type order struct {
	Do   string   `json:"do"`
	Spec *Cluster `json:"spec,omitempty"` // for prepare and clear
	Key  string   `json:"key,omitempty"`  // for prepare: the contents of the cluster's key file
	Meta []string `json:"meta,omitempty"` // for serve: the addresses of the metadata replicas
}

// A reply says that a node has done what it was told, or why not.
type reply struct {
	Node    string `json:"node"`
	Done    string `json:"done"`
	Address string `json:"address,omitempty"` // in reply to prepare: the daemon's address
	Err     string `json:"err,omitempty"`
}
