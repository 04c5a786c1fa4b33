//! Installs the Python package as a user would, and runs the sample projects with Django 6.

use anyhow::Result;

use crate::packages::python::{unittest, unittest_with_django};

#[test]
fn the_sample_projects_pass_with_django_6() -> Result<()> {
    unittest_with_django("test_kit", "6.0.11")?;
    unittest_with_django("test_kit", "6.1.4")
}

#[test]
fn the_package_installs_from_a_wheel_and_from_a_git_url() -> Result<()> {
    unittest("test_install")
}
