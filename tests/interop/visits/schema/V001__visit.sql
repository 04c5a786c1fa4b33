-- One row for each request that the contract's drivers serve.
CREATE TABLE visit (id text PRIMARY KEY, host text NOT NULL);
