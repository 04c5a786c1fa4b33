// The setup file of a project whose tests know nothing of tenants.
import { useDefaultTenant } from "../../dist/testing.js";

useDefaultTenant();
